import jakarta.jms.ConnectionFactory;
import java.math.BigDecimal;
import java.util.Map;
import java.util.Scanner;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jms.annotation.EnableJms;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.core.JmsMessagingTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.jms.support.converter.MappingJackson2MessageConverter;
import org.springframework.jms.support.converter.MessagingMessageConverter;

/**
 * A Spring JMS service. Arguments: a URL (tcp:// for Artemis's core protocol, or amqp://), and the queue on which it
 * answers an Order with an Invoice. It prints one line for each command on standard input; see {@link #run}.
 */
@EnableJms
public class SpringPeer {
    public record Order(int id, BigDecimal amount) {}
    public record Refund(int id) {}
    public record Invoice(int id, BigDecimal total) {}

    static final Order ORDER = new Order(7, new BigDecimal("12345678901234567.89"));
    static final MappingJackson2MessageConverter converter = new MappingJackson2MessageConverter();
    static ConnectionFactory connections;
    static DefaultMessageListenerContainer subscriber;

    @Bean
    DefaultJmsListenerContainerFactory jmsListenerContainerFactory() {
        var factory = new DefaultJmsListenerContainerFactory();
        factory.setConnectionFactory(connections);
        factory.setMessageConverter(converter);
        return factory;
    }

    @JmsListener(destination = "${requests}")
    public Invoice quote(Order order) {
        return new Invoice(order.id(), order.amount());
    }

    public static void main(String[] arguments) {
        String url = arguments[0];
        connections = url.startsWith("tcp") ? new ActiveMQConnectionFactory(url) : new JmsConnectionFactory(url);
        converter.setTypeIdPropertyName("_type");
        converter.setTypeIdMappings(Map.of("Order", Order.class, "Refund", Refund.class, "Invoice", Invoice.class));
        System.setProperty("requests", arguments[1]);
        new AnnotationConfigApplicationContext(SpringPeer.class);
        for (var input = new Scanner(System.in); input.hasNextLine();) {
            try {
                System.out.println(run(input.nextLine().split(" ")));
            } catch (Exception error) {
                System.out.println(NestedExceptionUtils.getMostSpecificCause(error).toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static Object run(String[] words) throws InterruptedException {
        var jms = template();
        String destination = words[1];
        switch (words[0]) {
            case "order" -> jms.convertAndSend(destination, ORDER);
            case "refund" -> jms.convertAndSend(destination, new Refund(8));
            case "publish" -> {
                jms.setPubSubDomain(true);
                jms.convertAndSend(destination, ORDER);
            }
            case "receive" -> {
                return jms.receiveAndConvert(destination);
            }
            case "request" -> {
                var messaging = new JmsMessagingTemplate(jms);
                messaging.setJmsMessageConverter(new MessagingMessageConverter(converter));
                return messaging.convertSendAndReceive(destination, ORDER, Invoice.class);
            }
            case "subscribe" -> subscribe(destination, words[2], words[3]);
            case "leave" -> subscriber.shutdown();
            default -> throw new IllegalArgumentException(words[0]);
        }
        return "done";
    }

    static JmsTemplate template() {
        var jms = new JmsTemplate(connections);
        jms.setMessageConverter(converter);
        jms.setReceiveTimeout(60_000);
        return jms;
    }

    /** Joins a shared durable subscription, and sends "java" to the queue `results` for each message. */
    static void subscribe(String topic, String name, String results) throws InterruptedException {
        subscriber = new DefaultMessageListenerContainer();
        subscriber.setConnectionFactory(connections);
        subscriber.setDestinationName(topic);
        subscriber.setSubscriptionName(name);
        subscriber.setSubscriptionShared(true);
        subscriber.setSubscriptionDurable(true);
        subscriber.setMessageListener(
            (jakarta.jms.MessageListener) message -> new JmsTemplate(connections).convertAndSend(results, "java"));
        subscriber.afterPropertiesSet();
        subscriber.start();
        while (!subscriber.isRegisteredWithDestination()) {
            Thread.sleep(10);
        }
    }
}
