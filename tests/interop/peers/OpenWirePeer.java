import java.nio.charset.StandardCharsets;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQBytesMessage;
import org.apache.activemq.command.ActiveMQTextMessage;

/**
 * Describes the first message of a queue as Classic's own client receives it. Arguments: tcp:// URL, queue.
 * It names no JMS type, because Classic 5 uses javax.jms and Classic 6 uses jakarta.jms.
 */
public class OpenWirePeer {
    public static void main(String[] arguments) throws Exception {
        var connection = new ActiveMQConnectionFactory(arguments[0]).createConnection();
        connection.start();
        var session = connection.createSession(false, 1);
        Object message = session.createConsumer(session.createQueue(arguments[1])).receive(60_000);
        String description = message instanceof ActiveMQTextMessage text ? "text: " + text.getText()
                : message instanceof ActiveMQBytesMessage ? "bytes" : String.valueOf(message);
        System.out.write(description.getBytes(StandardCharsets.UTF_8));
        System.out.flush();
        connection.close();
    }
}
